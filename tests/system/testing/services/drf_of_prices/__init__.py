"""Django with its REST framework, a transaction for each request, and a signal that invalidates."""
