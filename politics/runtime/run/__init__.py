"""A *run*: one call of a job, from its arguments to its recorded outcome. Start at `supervisor.py`.

1. `lease_holder.py` holds the lease, and `protocols.py` says what a term must offer.
2. `term_parameter.py` decides whether the job gets the term as an argument, and `resumable_job.py` checks a
   job that gets items.
3. `supervisor.py` calls the job, inside `user_code.py` and `django.py`. Meanwhile, `runtime/stopping` watches it.
4. `outcome.py` classifies how it ended, and `error_text.py` and `stack.py` describe its error.
5. `metadata.py` writes the result to the lease record.
"""
