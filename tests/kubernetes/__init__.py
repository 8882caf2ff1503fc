"""What is specific to Kubernetes, on a real API server. `make kubernetes` runs these tests and the store contract.

No kubelet runs. A "pod" is a local process with the files and environment variables that a kubelet would provide.
"""
