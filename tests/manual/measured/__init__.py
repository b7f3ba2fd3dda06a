"""Writes the measured figures of the manual and the README from saved results."""
