"""A real Kubernetes node for tests, with its images and plain stores."""
