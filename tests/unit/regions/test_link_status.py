"""What an operator sees of a bad or dead link: `status`, its lines, the metrics and the conditions."""

import pytest

from crdtcache.cli.output import overview_lines
from crdtcache.server.http.metrics import exposition
from tests.memory import MemoryCluster


def records(node, kind):
    return [each for each in node.status()["condition_records"] if each["kind"] == kind]


def lines_of(node):
    return list(overview_lines([node.status()]))


def test_a_dead_link_shows_its_detour_and_its_silence_until_it_is_back():
    with MemoryCluster(3, regions=["eu", "us", "ap"]) as cluster:
        eu = cluster[0]
        cluster.advance("3s")
        assert "region us: direct, lag 0 ms" in lines_of(eu)
        cluster.cut("eu", "us")
        cluster.advance("20s")
        regions = eu.status()["regions"]
        assert (regions["us"]["via"], regions["ap"]["via"]) == ("ap", None)
        assert 20_000 <= regions["us"]["silent_ms"] < 21_500
        assert max(regions["us"]["lag_ms"], regions["ap"]["silent_ms"]) < 1_500
        [line] = [line for line in lines_of(eu) if line.startswith("region us")]
        assert line.startswith("region us: through ap, lag ")
        assert line.endswith(("silent for 20 s", "silent for 21 s"))
        [record] = records(eu, "link")
        assert record["subject"] == "us"
        assert record["text"].endswith("writes take a detour through ap")
        metrics = exposition([eu.status()])
        assert f'crdtcache_detour{{node="{eu.name}",region="us",via="ap"}} 1\n' in metrics
        assert f'crdtcache_silent_seconds{{node="{eu.name}",region="us"}} 2' in metrics
        cluster.heal()
        cluster.advance("5s")
        assert eu.status()["regions"]["us"]["via"] is None
        assert not records(eu, "link")


def test_a_region_that_is_cut_off_keeps_its_lag_and_has_one_condition_at_a_time():
    with MemoryCluster(4, regions=["eu", "us"]) as cluster:
        eu = cluster[0]
        cluster.advance("3s")
        cluster.cut("eu", "us")
        cluster.advance("10s")
        [record] = records(eu, "link")
        assert "has been silent for 1" in record["text"]
        assert not records(eu, "region")
        cluster.advance("50s")
        assert (len(records(eu, "link")), len(records(eu, "region"))) == (0, 1)
        us = eu.status()["regions"]["us"]
        assert 60_000 <= us["silent_ms"] < 62_000
        assert 60_000 <= us["lag_ms"] < 62_000


def test_two_regions_say_why_their_waits_are_slow_and_advise_forget_only_for_a_silent_member():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu = cluster[0]
        role = eu.cached(key="role", partition_ttl="5s")(lambda: "member")
        role()
        cluster.advance("3s")
        cluster.latency("1s", "eu", "us")
        cluster.advance("6s")
        [record] = records(eu, "link")
        assert record["text"].startswith("the link to us is slow (a round trip takes up to 200")
        assert "no third region offers a better way" in record["text"]
        cluster.cut("eu", "us")
        cluster.advance("4s")
        assert records(eu, "partition-ttl")[0]["text"].endswith("do not arrive in time: check the network")
        cluster.advance("15s")
        assert "crdtcache forget" in records(eu, "partition-ttl")[0]["text"]


def test_two_hosts_do_not_report_a_brief_delay():
    with MemoryCluster(2) as cluster:
        cluster.advance("5s")
        for tenth in range(60):
            cluster.latency("150ms" if tenth < 10 else 0)
            cluster.advance("100ms")
            assert not records(cluster[0], "link")


def test_two_hosts_say_why_their_waits_are_slow():
    with MemoryCluster(2) as cluster:
        one, other = cluster
        cluster.advance("5s")
        assert not records(one, "link")
        cluster.latency("150ms")
        cluster.advance("5s")
        [record] = records(one, "link")
        assert record["text"].startswith(f"the link to {other.name} is slow (a round trip takes 30")
        cluster.latency(0)
        cluster.advance("5s")
        assert not records(one, "link")


@pytest.mark.parametrize("regions", [["eu", "us"], ["eu"]])
def test_the_lag_is_the_time_that_a_write_takes(regions):
    with MemoryCluster(2, regions=regions) as cluster:
        for delay_ms in (1_000, 40):
            cluster.latency(f"{delay_ms}ms")
            cluster.advance("8s")
            assert cluster[0].status()["regions"][regions[-1]]["lag_ms"] == pytest.approx(delay_ms, abs=10)


def test_the_own_region_of_a_lone_node_has_no_lag():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        cluster.advance("3s")
        status = cluster[0].status()
        assert (status["regions"]["eu"]["peers"], status["regions"]["eu"]["lag_ms"]) == (0, None)
        assert f'crdtcache_lag_seconds{{node="{cluster[0].name}",region="eu"}}' not in exposition([status])


def test_each_cause_of_a_bad_link_is_logged_once(caplog):
    with MemoryCluster(3, regions=["eu", "us", "ap"]) as cluster:
        cluster.advance("3s")
        cluster.latency("600ms", "eu", "us")
        cluster.advance("9s")
        cluster.cut("eu", "us")
        cluster.advance("7s")
        lines = [line for line in caplog.messages if line.startswith("the link to us ")]
        assert [line.split()[4:7] for line in lines] == [["is", "slow", "(a"], ["has", "been", "silent"]]


def test_living_hosts_of_one_region_without_a_link_have_a_condition():
    with MemoryCluster(3, regions=["eu", "us"]) as cluster:
        first, second = (node for node in cluster if node.region == "eu")
        cluster.advance("3s")
        cluster.cut(first, second)
        cluster.advance("15s")
        assert not records(first, "link")
        cluster.advance("10s")
        for _ in range(60):
            cluster.advance("2s")
            for node, other in (first, second), (second, first):
                [record] = records(node, "link")
                assert record["subject"] == other.name
                assert "may see old values" in record["text"]
        cluster.heal()
        cluster.advance("10s")
        assert not records(first, "link")


@pytest.mark.parametrize("size", [2, 3])
def test_a_host_that_no_member_hears_is_not_called_running(size):
    with MemoryCluster(size) as cluster:
        cluster.advance("3s")
        for other in list(cluster)[1:]:
            cluster.cut(cluster[0], other)
        for second in range(90):
            if second == 70:
                cluster.heal()
            cluster.advance("1s")
            assert [records(node, "link") for node in cluster] == [[]] * size


def test_a_stall_does_not_make_a_lost_host_look_running():
    with MemoryCluster(3) as cluster:
        cluster.advance("3s")
        cluster.cut(cluster[0])
        cluster.advance("7s")
        cluster.clock.tick("20s")
        for _ in range(20):
            cluster.advance("1s")
            assert [records(node, "link") for node in cluster] == [[]] * 3
