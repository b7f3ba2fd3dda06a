"""A model test: `game` plays the same steps on Punctual and on `reference`, and `plays` lets Hypothesis choose them."""
