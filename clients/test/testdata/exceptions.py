"""Checks the exceptions that only the Python client has. The arguments are the URLs of a node and of a closed port."""

import sys
import unittest

from watchcast import Client, LockLost, Mirror

node, nowhere = sys.argv[1:]


class Exceptions(unittest.TestCase):
    def test_mirror_raises_built_in_exceptions(self) -> None:
        with self.assertRaises(ConnectionError):
            Mirror(node, "a.>.b")
        with self.assertRaises(TimeoutError):
            Mirror(nowhere, timeout=0.1)

    def test_with_block_reports_a_lost_lock(self) -> None:
        client = Client(node)
        with self.assertRaises(LockLost), client.lock("lost", ttl=600) as lock:
            client.delete(lock.key)
            lock.wait()

    def test_lock_without_waiting(self) -> None:
        client = Client(node)
        with client.lock("once", ttl=600, timeout=0), self.assertRaises(TimeoutError):
            client.lock("once", ttl=600, timeout=0)
        self.assertEqual(client.list("once.>"), [])


unittest.main(argv=sys.argv[:1])
