"""``pytest --quorate-explore``: the search of tests that use Quorate's fixtures."""
