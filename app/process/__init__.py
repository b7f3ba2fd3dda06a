"""The parts that all processes share: a deadline for stopping, signs of life, routines, and fail points."""
