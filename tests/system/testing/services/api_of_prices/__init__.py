"""FastAPI with SQLModel, Prometheus and Sentry."""
