"""Replaces the processes of a running server, without interrupting a run or a request."""
