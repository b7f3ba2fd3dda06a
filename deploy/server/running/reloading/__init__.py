"""Replaces the processes without interrupting a run."""
