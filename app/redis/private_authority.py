"""TLS to the Redis of a joined machine's server."""

import socket
import ssl

import redis


class Connection(redis.SSLConnection):
    """Trusts only the authority in `ssl_ca_certs`.

    redis-py would also trust those of the system, and load them for each connection, at a cost of 1 MB and 0.1 s.
    """

    def _wrap_socket_with_ssl(self, sock: socket.socket) -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cafile=self.ca_certs)
        return context.wrap_socket(sock, server_hostname=self.host)


def use_in(client: redis.Redis) -> None:
    """Change a client that has not connected yet. The scheme of its URL would win over an argument."""
    client.connection_pool.connection_class = Connection
