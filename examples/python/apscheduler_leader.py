"""Runs APScheduler 3 on one of several machines. If the leader fails, another machine takes over.

Run ``python apscheduler_leader.py`` on every machine.
"""

from socket import gethostname

from apscheduler.schedulers.background import BackgroundScheduler

from twistedkv.client import BlockingClient

kv = BlockingClient()


def report() -> None:
    print("reporting", flush=True)


def schedule() -> None:
    scheduler = BackgroundScheduler()  # a new one for each term, so that it does not repeat another leader's runs
    scheduler.add_job(report, "cron", minute=0)
    scheduler.start()
    try:
        leading.when_lost()
    finally:
        scheduler.shutdown()  # waits for running jobs
        print("stopped", flush=True)


with kv.leading("scheduler", gethostname(), ttl_s=10) as leading:
    leading.run(schedule)  # calls schedule() whenever this machine leads
