"""Calendars: their days, their edits, and the effect of an edit on tasks."""
