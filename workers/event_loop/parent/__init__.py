"""The side of the event loop processes that runs in the worker's main process."""
