"""Working days, and how they move or remove slots."""
