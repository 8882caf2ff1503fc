"""The application that the manual builds. Run its commands in examples/shop."""
