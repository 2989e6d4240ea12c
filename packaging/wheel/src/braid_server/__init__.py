"""Braid's programs, and a throwaway node for tests. With pytest, use the fixture `braid_node`."""

from braid_server._node import BraidError, Node, find_program

__all__ = ["BraidError", "Node", "find_program"]
