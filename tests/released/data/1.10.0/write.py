"""This release has no new format. The earlier releases' `write.py` run on its code, and write all of its samples."""
