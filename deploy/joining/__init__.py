"""Further machines of `punctual server`: their logins on the server, and the worker that each of them runs."""
