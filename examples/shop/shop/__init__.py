"""The application that the manual builds, starting at docs/tutorial-jobs.md. Run its commands in examples/shop."""
