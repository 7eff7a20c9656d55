"""The rules of transactions without a database. `tests/system/transactions` has the real ones."""
