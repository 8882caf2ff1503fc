"""What `Group.status()` and `peers()` returned in earlier releases, as a cache would keep it."""
