"""Connects the job queue to SQLite, PostgreSQL or MySQL. Start at `database.py`, which chooses the backend."""
