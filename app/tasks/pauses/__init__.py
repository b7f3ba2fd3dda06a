"""The end of a pause, and the slots and runs that it has held back."""
