"""The rules that Punctual's workers share with connected apps."""
