"""One soak with every feature on: see "The soak" in docs/internals/testing.md. scripts/test-soak starts it."""
