"""Database users with a connection limit, which does not apply to the superuser of the tests."""

from contextlib import ExitStack, contextmanager, suppress
from uuid import uuid4

import psycopg
from sqlalchemy import make_url

from support.replicas import plain


class CappedUser:
    def __init__(self, admin, name, url):
        self.admin, self.name, self.url = admin, name, url

    def set_limit(self, limit):
        self.admin.execute(f"ALTER ROLE {self.name} CONNECTION LIMIT {limit}")

    def count(self):
        """Return the number of its open connections."""
        return self.admin.execute("SELECT FROM pg_stat_activity WHERE usename = %s", [self.name]).rowcount

    @contextmanager
    def other_app(self, most=100):
        """Hold connections of this user, as many as PostgreSQL accepts."""
        with ExitStack() as held:
            with suppress(psycopg.OperationalError):
                for _ in range(most):
                    held.enter_context(psycopg.connect(plain(self.url), autocommit=True))
            yield


@contextmanager
def capped_user(url, limit):
    """Yield a new user with the rights of the tables' owner."""
    name, password = f"capped_{uuid4().hex[:8]}", uuid4().hex
    own_url = make_url(url).set(username=name, password=password).render_as_string(hide_password=False)
    with psycopg.connect(plain(url), autocommit=True) as admin:
        admin.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{password}' CONNECTION LIMIT {limit} IN ROLE CURRENT_USER")
        try:
            yield CappedUser(admin, name, own_url)
        finally:
            admin.execute("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = %s", [name])
            admin.execute(f"REASSIGN OWNED BY {name} TO CURRENT_USER; DROP OWNED BY {name}; DROP ROLE {name}")
