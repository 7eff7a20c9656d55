"""The private parts of the backend for Django."""
