"""The embedded PostgreSQL and Redis, and their programs."""
