"""Which silent members a successor need not await."""

from types import SimpleNamespace

from crdtcache.core.clock import MS
from crdtcache.followers.protocol.missed_members import MissedMembers


def test_a_member_is_missed_only_when_it_is_overdue_and_the_disk_has_its_last_frame():
    missed = MissedMembers(1_000)
    disk = SimpleNamespace(taken=4, saved=4)

    def missed_at(at_ms):
        missed.review({7: 100 * MS, 8: at_ms * MS}, disk, at_ms * MS)
        return missed.origins

    assert not missed_at(200)
    disk.taken = 5
    assert not missed_at(2_000)
    disk.saved = 5
    assert missed_at(2_100) == {7}
