"""`Namespace`: the keys with one prefix as a mapping, with its locks and its sliding expiry."""
