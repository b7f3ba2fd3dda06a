"""`punctual tasks` and its options."""
