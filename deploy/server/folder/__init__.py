"""The data folder: its files, its settings and its control socket."""
