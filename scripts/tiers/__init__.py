"""The logic of scripts/test-extended and scripts/check-tiers (docs/internals/testing.md)."""
