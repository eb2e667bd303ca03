"""Runs APScheduler 3 on one of several machines. If the leader fails, another machine takes over.

Run ``python apscheduler_leader.py`` on every machine.
"""

from socket import gethostname

from apscheduler.schedulers.background import BackgroundScheduler

from twistedkv.client import BlockingClient, Compare, Key

kv = BlockingClient()


def report(is_same_term: Compare) -> None:
    print("reporting", flush=True)
    kv.txn(when=[is_same_term], then=[Key("last-report").put(gethostname())])


def schedule() -> None:
    scheduler = BackgroundScheduler()  # a new one for each term, so that it does not repeat another leader's runs
    scheduler.add_job(report, "cron", minute=0, args=[leading.held])
    scheduler.start()
    try:
        leading.when_lost()
    finally:
        scheduler.shutdown()  # waits for running jobs
        print("stopped", flush=True)


with kv.leading("scheduler", gethostname(), ttl_s=10) as leading:
    leading.run(schedule)  # calls schedule() whenever this machine leads
