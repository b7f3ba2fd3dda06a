"""Convert the entries of other schedulers into tasks, for imports and for apps that Punctual follows."""
