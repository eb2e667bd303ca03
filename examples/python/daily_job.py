"""Runs a job once a day on one of several machines. If the leader fails, another machine repeats an unfinished job.

Run ``python daily_job.py`` on every machine.
"""

from datetime import date
from socket import gethostname

from twistedkv.client import BlockingClient, Key

kv = BlockingClient()


def back_up() -> None:
    print("backing up", flush=True)


def every_day() -> None:
    while True:
        today = str(date.today())
        if kv.get_text("last-backup") != today:
            back_up()
            kv.txn(when=[leading.held], then=[Key("last-backup").put(today)])
        leading.sleep(60)  # raises NotElectedError if the leadership is lost


with kv.leading("backup", gethostname(), ttl_s=10) as leading:
    leading.run(every_day)  # calls every_day() whenever this machine leads
