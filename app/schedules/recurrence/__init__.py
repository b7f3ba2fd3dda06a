"""Cron expressions and RRULEs."""
