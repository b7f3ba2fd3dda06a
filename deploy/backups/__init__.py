"""The parts of `deploy.backup` and `deploy.restore`, and the backup before an upgrade."""
