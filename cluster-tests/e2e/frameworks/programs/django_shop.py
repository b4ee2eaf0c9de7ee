"""Django migrates its own applications and a shop, twice, and then uses the shop's models."""

import importlib
import os
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import django
from django.db import IntegrityError, connection, transaction

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "alluvium"}}
"""
FIRST = """
from django.db import models

class Total(models.Model):
    kind = models.TextField(primary_key=True)
    total = models.BigIntegerField()
    class Meta:
        managed = False
        db_table = "totals"

class Item(models.Model):
    name = models.CharField(max_length=30, unique=True)
    kind = models.CharField(max_length=10, db_index=True)
    price = models.DecimalField(max_digits=8, decimal_places=2, db_comment="in euros")
    details = models.JSONField(default=dict)
    created = models.DateTimeField(auto_now_add=True)
"""
SECOND = FIRST.replace("30", "60").replace(", db_index=True", "")
SECOND += "    stock = models.PositiveIntegerField(default=0)\n"


def manage(*words: str) -> str:
    return subprocess.check_output([sys.executable, "-m", "django", *words], text=True)


os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
# Django's own applications have foreign keys, which need a setting.
if "--with-auth" not in sys.argv:
    SETTINGS = SETTINGS.replace('"django.contrib.auth", ', "")
Path("settings.py").write_text(SETTINGS)
Path("shop").mkdir()
for source in FIRST, SECOND:
    Path("shop/models.py").write_text(source)
    manage("makemigrations", "shop")
    manage("migrate")
inspected = manage("inspectdb", "shop_item")
for expected in "BigAutoField(primary_key=True)", "(unique=True", "in euros":
    assert expected in inspected, inspected

sys.path.insert(0, ".")
django.setup()
models = importlib.import_module("shop.models")
items = models.Item.objects
connection.cursor().execute(
    "CREATE MATERIALIZED VIEW totals AS SELECT kind, sum(stock) AS total FROM shop_item GROUP BY 1"
)
with transaction.atomic():
    items.create(name="saw", kind="tool", price=Decimal("9.50"), stock=2, details={"teeth": 40})
    items.bulk_create([models.Item(name=name, kind="tool", price=1) for name in ("awl", "axe")])
    items.update_or_create(name="axe", defaults={"stock": 3})
try:
    with transaction.atomic():
        items.update(stock=100)
        items.create(name="saw", kind="tool", price=1)
    raise AssertionError("a name was accepted twice")
except IntegrityError:
    pass
assert items.get(name="saw").details == {"teeth": 40}
assert items.filter(name="awl").delete()[0] == 1
assert list(models.Total.objects.values_list()) == [("tool", 5)]
