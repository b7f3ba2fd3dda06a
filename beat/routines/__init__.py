"""Slow or waiting work of a beat. Each routine has a separate thread."""
