"""Django's settings for outage.py. Its connections are persistent, so that an outage breaks them."""
import os

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql", "HOST": os.environ["TEST_POSTGRES"], "NAME": "app", "USER": "app",
        "CONN_MAX_AGE": None,
    },
}
INSTALLED_APPS = ["django_celery_results"]
USE_TZ = True
