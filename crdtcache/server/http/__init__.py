"""The HTTP port: keys as web resources, pages for probes and Prometheus, and a live view of the cluster."""
