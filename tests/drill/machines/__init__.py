"""`script/drill --machines`: the three machines of the guide in network namespaces, and the loss of one of them."""
