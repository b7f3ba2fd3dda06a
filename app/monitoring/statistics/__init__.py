"""The outcomes, delays and durations of past runs."""
