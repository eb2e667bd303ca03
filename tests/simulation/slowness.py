"""Ways in which a member can be slow. Each lasts until its machine is repaired."""

RETRANSMISSION_S = 0.2


def starve(machine, pause_s=0.27, period_s=0.3):
    """The process runs for only a part of each period."""
    condition = machine.condition

    def pause():
        if machine.condition is condition:
            if machine.process is not None:
                machine.process.time.pause_for(pause_s)
            machine.world.clock.callLater(period_s, pause)

    pause()


def lose_packets(machine, share=0.15):
    """TCP sends some of its messages again, and later ones wait for them."""
    machine.condition.network_delay_s = lambda random: RETRANSMISSION_S * (random.random() < share)


def move_away(machine, round_trip_s=0.09):
    machine.condition.network_delay_s = lambda random: round_trip_s / 2


SLOWNESS = {"member is starved": starve, "member loses packets": lose_packets, "member is distant": move_away}
