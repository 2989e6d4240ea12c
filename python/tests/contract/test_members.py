"""Members of a consumer group: commits, callbacks, a hung handler, and a stream that is created again."""

import pytest
from clients import CallError
from cluster import UNLIMITED, wait_for
from counting import assert_once_and_in_order, open_shards, write


def poll_until(what, members, condition):
    """Polls members that have nothing to read."""

    def has_happened():
        assert [member.poll(timeout=0.05) for member in members] == [None] * len(members)
        return condition()

    wait_for(what, has_happened)


@pytest.mark.parametrize("manual", [False, True], ids=["automatic", "manual"])
def test_a_commit_is_stored_when_it_returns(new_driver, new_stream, manual):
    stream = new_stream(1)
    write(stream, range(50))
    member = new_driver().member(stream, name="a", manual=manual, max_batch_records=10)
    committed = member.take(20)
    member.call("commit")
    member.driver.kill()
    assert new_driver().member(stream, name="a").poll()["numbers"][0] == len(committed)


@pytest.mark.parametrize("manual", [False, True], ids=["automatic", "manual"])
def test_only_an_automatic_member_commits_by_polling(driver, new_stream, manual):
    stream = new_stream(1)
    write(stream, range(50))
    member = driver.member(stream, manual=manual, max_batch_records=10)
    member.take(20)
    in_progress = member.poll()["numbers"]
    member.call("close")
    assert driver.member(stream).poll()["numbers"][0] == (0 if manual else in_progress[0])


def test_a_commit_fails_if_the_shard_was_taken(driver, new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    member = driver.member(stream, manual=True)
    member.take(10)
    stream.reset_group("billing", "earliest", force=True)
    with pytest.raises(CallError) as refusal:
        member.call("commit")
    assert refusal.value.reason == "LEASE_LOST"
    assert member.take(10) == list(range(10))


def test_a_member_can_commit_a_shard_that_is_revoked(driver, stream):
    write(stream, range(100))
    first = driver.member(stream, manual=True, callbacks=True, commit_on_revoke=True)
    first.take(100)
    assert (first.shards("assign"), first.shards("revoke")) == (sorted(open_shards(stream)), [])

    # The second member would read the records again if the commit came too late.
    second = driver.member(stream, callbacks=True)
    poll_until("a shard has moved", [first, second], lambda: second.shards("assign"))
    [moved] = second.shards("assign")
    assert first.shards("revoke") == [moved]
    write(stream, range(100, 200))
    batch = second.poll()
    assert batch["shard"] == moved
    assert min(batch["numbers"]) >= 100


def test_callbacks_follow_a_split(driver, new_stream):
    stream = new_stream(1)
    [parent] = open_shards(stream)
    member = driver.member(stream, callbacks=True)
    poll_until("the member has the shard", [member], lambda: member.shards("assign"))
    stream.split(parent)

    def has_children():
        member.poll(timeout=0.05)  # a client may return the shard's end as a batch
        return member.shards("assign") == sorted([parent, *open_shards(stream)])

    wait_for("the member has the children", has_children)
    assert member.call("events")[:2] == [["assign", [parent]], ["revoke", [parent]]]
    assert member.shards("revoke") == [parent]


def test_a_hung_handler_loses_its_shards_after_the_poll_interval(driver, stream):
    write(stream, range(100))
    hung = driver.member(stream, max_poll_interval=2, callbacks=True)
    assert hung.poll()["numbers"]
    healthy = driver.member(stream)
    assert_once_and_in_order(healthy.take(100), range(100))
    healthy.call("commit")
    healthy.call("close")

    lost = hung.shards("assign")
    write(stream, range(100, 200))
    assert_once_and_in_order(hung.take(100), range(100, 200))
    assert hung.shards("revoke") == lost


def test_a_member_of_a_deleted_stream_leaves_the_new_one_to_its_replacement(driver, stream):
    write(stream, range(100))
    failed = driver.member(stream, name="failed")
    failed.take(100)
    failed.call("commit")
    stream.delete()
    with pytest.raises(CallError) as error:
        failed.poll()
    assert error.value.reason in ("STREAM_NOT_FOUND", "STREAM_NOT_ACTIVE")

    # Nobody closes the failed member.
    stream.create(2, limits=UNLIMITED)
    write(stream, range(100, 200))
    replacement = driver.member(stream, name="replacement")
    assert_once_and_in_order(replacement.take(100), range(100, 200))
    assert replacement.poll(timeout=6) is None  # longer than any pause between two heartbeats
    assert stream.groups()["billing"].members == ["replacement"]
