"""Pauses, and the slots and runs that they have held back."""
