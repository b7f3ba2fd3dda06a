"""What every process of Punctual has: a deadline for stopping, signs of life, routines, and fail points."""
