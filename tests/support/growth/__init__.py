"""The parts of `test_growth.py`: a meter for buffers, and the work that it measures."""
