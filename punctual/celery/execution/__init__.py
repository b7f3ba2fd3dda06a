"""The process in which an app executes a run."""
