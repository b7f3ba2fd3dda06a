"""Where the settings of a server's processes come from."""
