"""Find tasks by words and rare values."""
