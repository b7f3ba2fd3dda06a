"""Receive messages, and put unreadable or foreign messages aside."""
