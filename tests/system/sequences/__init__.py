"""The model-based test of whole sequences. See test_sequences.py, and docs/contributing/testing.md."""
