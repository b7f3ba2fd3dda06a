"""Hand calls with a distant start to Punctual."""
