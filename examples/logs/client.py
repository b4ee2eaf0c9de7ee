"""A log service: it ships raw lines and OTLP records, and reads the health of services."""

import itertools
import json
import time
import urllib.error
import urllib.request

from alluvium_client import Client, Row

MINUTES = """
    SELECT minute, entries, error_rate, week_ago, p50_ms, p99_ms,
           predict(model, entries, error_rate) AS anomaly
    FROM (SELECT * FROM logs.weekly WHERE service = $1 ORDER BY minute DESC LIMIT 8) latest
    CROSS JOIN (SELECT model FROM logs.usual WHERE service = $1) usual
    ORDER BY minute DESC"""
TEMPLATES = """
    SELECT template, entries, last_at FROM logs.templates WHERE service = $1
    ORDER BY entries DESC, template LIMIT 5"""
ALERTS = "SELECT * FROM logs.alerts ORDER BY minute DESC, service LIMIT 5"
SILENT_HOSTS = "SELECT host, last_at FROM logs.silent_hosts ORDER BY host"
EXPORT_ATTEMPTS = 200


class Logs:
    """`otlp` has the HTTP addresses of the nodes."""

    def __init__(self, db: Client, otlp: list[str]) -> None:
        self.db, self.otlp = db, otlp
        self.access = db.producer("logs-access", "logs.access")
        self.syslog = db.producer("logs-syslog", "logs.syslog")
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ship_access(self, lines: list[Row]) -> None:
        """Takes `host` and `line`. Lines that cannot be parsed go to `logs.unparsed`."""
        with self.access:
            self.access.extend(lines)

    def ship_syslog(self, lines: list[Row]) -> None:
        """Takes `year` and `line`."""
        with self.syslog:
            self.syslog.extend(lines)

    def export(self, resource_logs: list[Row]) -> None:
        """Sends OTLP as JSON and retries, as any OpenTelemetry exporter would."""
        body = json.dumps({"resourceLogs": resource_logs}).encode()
        for address in itertools.islice(itertools.cycle(self.otlp), EXPORT_ATTEMPTS):
            headers = {"content-type": "application/json"}
            request = urllib.request.Request(f"http://{address}/v1/logs", body, headers)
            try:
                self.http.open(request, timeout=30).close()
                return
            except OSError as error:
                if isinstance(error, urllib.error.HTTPError) and error.code != 503:
                    raise
                time.sleep(0.2)
        raise ConnectionError(f"none of {self.otlp} accepts OTLP")

    def page(self, service: str = "web") -> dict[str, list[Row]]:
        return {
            "By minute": self.db.query(MINUTES, service).rows(),
            "Templates": self.db.query(TEMPLATES, service).rows(),
            "Alerts": self.db.query(ALERTS).rows(),
            "Silent hosts": self.db.query(SILENT_HOSTS).rows(),
        }
