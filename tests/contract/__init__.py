"""The store contract: every store is a linearizable compare-and-swap register, tested against its real server.

Start with `test_register.py`. These modules run against every store:

- `test_register.py`, `test_hints.py`: the API, including use from threads and forked children. The basic tests
  are those of `election.testing.RegisterContract`, which `test_register_contract.py` tries on wrong stores.
- `test_histories.py`: concurrent clients record every call while the server is killed or frozen, or a proxy delays and
  drops responses. The history must be linearizable, and no swap may be sent twice. A swap whose response was lost may
  take effect at any later time or never, and a cell may be lost only while a volatile server is down.
- `test_linearizability.py`: tests that checker against known histories, brute force and deliberately broken registers.
- `test_faults.py`: lost responses, idle connections, Ctrl-C, concurrent `close` and the largest cells.
- `test_released.py`, `test_other_versions.py`: compatibility with earlier releases.

`test_ensembles.py` covers what etcd and ZooKeeper share, and `test_sql.py` what PostgreSQL and MySQL share. Each store
also has its own module for restarts, restores, failover, permissions and TLS. There, a rollback must invalidate all
earlier versions, and `remembers` must return False after any data loss.
"""
