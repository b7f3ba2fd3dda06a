"""The local server and the commands of an operator. Nothing else of the product imports it."""
