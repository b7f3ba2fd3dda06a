"""A connected worker's main process."""
