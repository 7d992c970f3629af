"""Makes a task that is given back return as soon as the pause allows. Pass it to a worker's --include."""
from qserver.celery import _give_backs

setattr(_give_backs, "DELAYS", (0.5,) * len(_give_backs.DELAYS))
