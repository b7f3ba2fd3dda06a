"""`punctual doctor` checks an installation and names a remedy for each problem. It changes and sends nothing."""
