"""Read and write text in the same way in the server and on the command line."""
