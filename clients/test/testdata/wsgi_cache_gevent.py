"""Patches the standard library first, as an application must for gunicorn's --preload with gevent workers."""

import importlib

importlib.import_module("gevent.monkey").patch_all()
application = importlib.import_module("wsgi_cache").application
