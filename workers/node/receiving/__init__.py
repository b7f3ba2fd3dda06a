"""Receive messages, and put aside those that this worker cannot use."""
