"""Work that has a thread of its own, because it may wait or take long."""
