"""The pages about the whole system, and those for administrators."""
