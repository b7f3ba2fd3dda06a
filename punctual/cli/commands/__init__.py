"""The commands. `punctual.cli.__main__` imports only the called command."""
