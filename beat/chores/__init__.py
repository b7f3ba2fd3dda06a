"""The chores: short steps that every beat repeats in turn."""
