"""Operations that build on `lifecycle`."""
