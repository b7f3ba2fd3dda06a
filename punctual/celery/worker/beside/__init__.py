"""The process beside a connected worker that talks to Punctual."""
