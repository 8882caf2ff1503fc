"""A FastAPI application under `async with jobs:` lives through a story of faults, and a judge reads its database.

Two uvicorn workers take steady requests. In each, the handlers and a job share one async engine on PostgreSQL.

    python -m tests.integration.politics.web_story        # the fixed story
    python -m tests.integration.politics.web_story 7 8    # random stories

`app` is the application, `lab` has the events, and `judge` the promises. A seed fixes the events and their order, but
not how the processes are scheduled.
"""
