"""The problems of the system itself: their kinds, their diagnosis and their incidents."""
