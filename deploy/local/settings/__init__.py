"""The sources of the settings of a server's processes."""
