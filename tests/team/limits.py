"""The test's times, in seconds. Those that fail a run are generous, because the machine may be overloaded."""

# The swarm's settings. They are short enough for quick rounds, and long enough for a busy machine.
ALERT_DELAY = 15
HEARTBEAT = 5
STANDBY_INTERVAL = 10
FAILOVER_DELAY = 30
# A drill repeats a failing command for this long.
DRILL = 40

VISIT_INTERVAL = 1
VISIT_TIMEOUT = 3

# How long a patch runs, so that two which begin at about the same time overlap.
PATCH = 10

# A command that takes longer while all hosts work hangs.
COMMAND = 900
# During a fault, a command may rightly wait forever, so its user gives up.
COMMAND_DURING_FAULT = 60
# For an effect that follows a command, such as a site's first answer.
EFFECT = 120

# The greatest age of the standby copy in a healthy swarm. The copy pauses during a move, a restore or a reboot.
STANDBY_AGE = 300
# How long the webhook's message of an automatic failover may trail the recovery of the swarm.
EVENT_DELAY = 20

# A longer outage needs an alert. Shoal gives a starting task two minutes, whatever the alert delay is.
UNANNOUNCED_OUTAGE = 180
# Shoal counts a route's errors over three minutes, and then waits for the alert delay.
ERROR_MEMORY = 240

# From the end of the faults to a healthy swarm. An abandoned reboot cannot be cancelled for three minutes.
RECOVERY = 480
# How long a problem may last before the user pastes its advice, and again between attempts.
ADVICE_DELAY = 15
ADVICE_INTERVAL = 120

# In a run of this length, every action must succeed at least once.
LONG_RUN = 2 * 3600
