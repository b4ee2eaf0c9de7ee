"""What each application's page must show, computed in plain Python from the whole workload.

Nothing here reads a result or any SQL. Each function takes the rounds that were played, and returns
a function with the parameters of the application's `page`.
"""

import math
import re
from collections import Counter, defaultdict
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import pairwise, permutations

import networkx
import numpy
from sklearn.covariance import EmpiricalCovariance
from sklearn.linear_model import LinearRegression


class Near:
    """Equals any number within a relative error of one of the given values."""

    def __init__(self, *values, error=1e-9):
        self.values, self.error = values, error

    def __eq__(self, other):
        close = {"rel_tol": self.error, "abs_tol": 1e-9}
        return other is not None and any(math.isclose(other, it, **close) for it in self.values)

    def __repr__(self):
        return f"Near{self.values}"


def rows_of(rounds, method):
    return [row for actions in rounds for row in actions.get(method, [])]


def current(rounds, key, upsert, delete=None):
    """Returns the rows that remain after all upserts and deletes."""
    rows = {}
    for method, changed in (action for actions in rounds for action in actions.items()):
        for row in changed if method in (upsert, delete) else []:
            found = tuple(row[column] for column in key)
            rows.pop(found, None)
            if method == upsert:
                rows[found] = row
    return list(rows.values())


def grouped(rows, key):
    groups = defaultdict(list)
    for row in rows:
        groups[key(row)].append(row)
    return groups


def of_last_hour(rows, time_of):
    """The workloads have no time near the start of the hour, so a test's length does not matter."""
    return [row for row in rows if time_of(row) > datetime.now(UTC) - timedelta(hours=1)]


def only(row, *columns):
    return {column: row[column] for column in columns}


def placed(rows):
    return [{"place": place, **row} for place, row in enumerate(rows[:5], 1)]


def retail(rounds):
    catalog = rows_of(rounds, "open") + rows_of(rounds, "edit_catalog")
    products = {it["product_id"]: it for it in catalog}
    lines = of_last_hour(rows_of(rounds, "place_orders"), lambda it: it["ordered_at"])
    sold = Counter(line["product_id"] for line in lines)
    reviews = current(rounds, ["review_id"], "post_reviews", "withdraw_reviews")
    reviews = grouped(reviews, lambda it: it["product_id"])
    votes = current(rounds, ["review_id", "customer_id"], "vote", "withdraw_votes")
    votes = grouped(votes, lambda it: it["review_id"])
    pairs = Counter()
    for lines in grouped(rows_of(rounds, "place_orders"), lambda it: it["order_id"]).values():
        pairs.update(permutations({line["product_id"] for line in lines}, 2))

    def rating(number):
        stars = [it["stars"] for it in reviews[number]] + [3.5] * 10
        return {**products[number], "reviews": len(stars) - 10, "score": sum(stars) / len(stars)}

    def scored(review):
        cast = [it["helpful"] for it in votes[review["review_id"]]]
        n, z, bound = len(cast), 1.96, 0
        if any(cast):
            p = sum(cast) / n
            spread = z * math.sqrt(p * (1 - p) / n + z * z / (4 * n * n))
            bound = (p + z * z / (2 * n) - spread) / (1 + z * z / n)
        counts = {"helpful": sum(cast), "votes": n, "wilson": bound}
        return only(review, "review_id", "stars", "body") | counts

    def page(product):
        number = int(product)
        best = sorted(map(scored, reviews[number]), key=lambda it: (-it["wilson"], it["review_id"]))
        others = sorted((-count, other) for (one, other), count in pairs.items() if one == number)
        rated = sorted(map(rating, products), key=lambda it: (-it["score"], it["product_id"]))
        price = products[number]["price"]
        return {
            "Sold in the last hour": [
                {"price": price, "copies": sold[number], "revenue": sold[number] * price}
            ],
            "Product": [only(rating(number), "title", "genre", "reviews", "score")],
            "Most helpful reviews": placed([it | {"wilson": Near(it["wilson"])} for it in best]),
            "Customers also bought": placed(
                [{"title": products[other]["title"], "orders": -count} for count, other in others]
            ),
            "Best rated": [only(it, "product_id", "title", "reviews", "score") for it in rated[:5]],
        }

    return page


def fitness(rounds):
    efforts = current(rounds, ["effort_id"], "upload", "delete_efforts")
    segments = {it["segment_id"]: it for it in rows_of(rounds, "load_segments")}
    passes = of_last_hour(rows_of(rounds, "record_passes"), lambda it: it["at"])
    passes = grouped(passes, lambda it: (it["source"], it["target"]))
    town = networkx.DiGraph()
    for road in rows_of(rounds, "load_roads"):
        stops = [it["stopped_s"] for it in passes[road["source"], road["target"]]]
        costs = {
            "popularity": road["length_m"] / (1 + math.log(1 + len(stops))),
            "distance": road["length_m"],
            "elevation": road["length_m"] + 50 * road["climb_m"],
            "interruptions": road["length_m"] + 20 * sum(stops) / max(1, len(stops)),
        }
        town.add_edge(road["source"], road["target"], **road, **costs)

    def board(segment, year=None):
        own = [it for it in efforts if it["segment_id"] == segment]
        own = [it for it in own if year in (None, it["started_at"].year)]
        rows = [
            {"athlete_id": who, "best_s": min(it["elapsed_s"] for it in all), "efforts": len(all)}
            for who, all in grouped(own, lambda it: it["athlete_id"]).items()
        ]
        for row in rows:
            row["place"] = 1 + sum(other["best_s"] < row["best_s"] for other in rows)
        return sorted(rows, key=lambda it: (it["place"], it["athlete_id"]))

    def minutes(athlete, length, climb):
        own = [it for it in efforts if it["athlete_id"] == athlete]
        if not own:
            return None
        x = [[segments[it["segment_id"]][name] for name in ["length_m", "climb_m"]] for it in own]
        model = LinearRegression().fit(x, [it["elapsed_s"] for it in own])
        return Near(model.predict([[length, climb]])[0] / 60)

    def page(athlete, segment, year, start, end):
        me, segment, summaries, points = int(athlete), int(segment), [], []
        for name in costs:
            path = networkx.dijkstra_path(town, int(start), int(end), name)
            roads = [town.edges[pair] for pair in pairwise(path)]
            length, climb = (sum(road[it] for road in roads) for it in ["length_m", "climb_m"])
            summary = {"route": name, "length_m": Near(length), "climb_m": Near(climb)}
            summaries.append(summary | {"minutes": minutes(me, length, climb)})
            points += [{"line": name, **only(road, "x", "y")} for road in roads]
        shown = ["place", "athlete_id", "best_s"]
        return {
            "All time": [only(it, *shown) for it in board(segment)[:5]],
            "In that year": [only(it, *shown) for it in board(segment, int(year))[:5]],
            "My places": [
                {"segment_id": number, **only(it, "place", "best_s", "efforts")}
                for number in segments
                for it in board(number)
                if it["athlete_id"] == me
            ],
            "My place by year": [
                {"year": number, **only(it, "place", "best_s")}
                for number in range(2020, 2030)
                for it in board(segment, number)
                if it["athlete_id"] == me
            ],
            "Routes, with my predicted time": summaries,
            "Map": points,
        }

    return page


def log_entries(rounds):
    """Yields the time, host, service, failure, milliseconds and message of each entry."""
    for row in rows_of(rounds, "ship_access"):
        if "[" in row["line"]:
            before, request, answer, *_, last = row["line"].split('"')
            at = datetime.strptime(before.split("[")[1], "%d/%b/%Y:%H:%M:%S %z] ")
            message = " ".join(request.split()[:2]).split("?")[0]
            took = int(last) / 1000 if last.strip().isdigit() else None
            yield at, row["host"], "web", int(answer.split()[0]) >= 500, took, message
    for row in rows_of(rounds, "ship_syslog"):
        at = datetime.strptime(f"{row['year']} {row['line'][:15]} +0000", "%Y %b %d %H:%M:%S %z")
        host, program, message = row["line"][16:].split(None, 2)
        failed = any(word in message.lower() for word in ["error", "fail", "invalid"])
        yield at, host, program.split("[")[0].rstrip(":"), failed, None, message
    for resource in rows_of(rounds, "export"):
        names = {it["key"]: it["value"]["stringValue"] for it in resource["resource"]["attributes"]}
        for record in resource["scopeLogs"][0]["logRecords"]:
            micros = int(record["timeUnixNano"]) // 1000
            at = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=micros)
            took, failed = record["attributes"][0]["value"], record["severityNumber"] >= 17
            origin = names["host.name"], names["service.name"]
            yield at, *origin, failed, took["doubleValue"], record["body"]["stringValue"]


def quantile(values, share):
    """The sketch is within 1 % of a value next to the quantile's rank."""
    values = sorted(it for it in values if it is not None)
    if not values:
        return None
    rank = share * (len(values) - 1)
    return Near(values[math.floor(rank)], values[math.ceil(rank)], error=0.0101)


def template(message):
    words = re.split(r"([\w.:-]+)", message)
    return "".join("<*>" if any(map(str.isdigit, word)) else word for word in words)


def logs(rounds):
    entries = list(log_entries(rounds))
    minutes = grouped(entries, lambda it: (it[2], it[0].replace(second=0, microsecond=0)))
    rates = {key: sum(it[3] for it in all) / len(all) for key, all in minutes.items()}
    earlier = {key: rates.get((key[0], key[1] - timedelta(days=7))) for key in rates}
    alerts = [
        {"minute": key[1], "service": key[0]}
        for key in sorted(rates, key=lambda it: (-it[1].timestamp(), it[0]))
        if earlier[key] is not None
        and len(minutes[key]) >= 10
        and rates[key] > 3 * earlier[key] + 0.25
    ]
    hosts = grouped(entries, lambda it: it[1])
    seen = {host: max(it[0] for it in all) for host, all in sorted(hosts.items())}

    def page(service):
        keys = sorted((key for key in minutes if key[0] == service), reverse=True)
        points = numpy.array([[len(minutes[key]), rates[key]] for key in keys])
        scores = numpy.sqrt(EmpiricalCovariance().fit(points).mahalanobis(points))
        recent = of_last_hour(entries, lambda it: it[0])
        texts = grouped([it for it in recent if it[2] == service], lambda it: template(it[5]))
        return {
            "By minute": [
                {
                    "minute": key[1],
                    "entries": len(minutes[key]),
                    "error_rate": rates[key],
                    "week_ago": earlier[key],
                    "p50_ms": quantile([it[4] for it in minutes[key]], 0.5),
                    "p99_ms": quantile([it[4] for it in minutes[key]], 0.99),
                    "anomaly": Near(score),
                }
                for key, score in zip(keys[:8], scores, strict=False)
            ],
            "Templates": [
                {"template": text, "entries": len(all), "last_at": max(it[0] for it in all)}
                for text, all in sorted(texts.items(), key=lambda it: (-len(it[1]), it[0]))[:5]
            ],
            "Alerts": alerts[:5],
            "Silent hosts": [
                {"host": host, "last_at": at}
                for host, at in seen.items()
                if at < datetime.now(UTC) - timedelta(minutes=10)
            ],
        }

    return page


def bus_messages(rounds):
    return rows_of(rounds, "publish") + rows_of(rounds, "publish_through_kafka")


def matching(rounds, pattern):
    """Returns the sorted ids of the messages whose topic matches."""

    def matches(wanted, words):
        if wanted[:1] == ["#"]:
            return any(matches(wanted[1:], words[skip:]) for skip in range(len(words) + 1))
        if not wanted or not words:
            return wanted == words
        return wanted[0] in ("*", words[0]) and matches(wanted[1:], words[1:])

    found = [
        it for it in bus_messages(rounds) if matches(pattern.split("."), it["topic"].split("."))
    ]
    return sorted(it["message_id"] for it in found)


def bus(rounds):
    messages = sorted(bus_messages(rounds), key=lambda it: (it["at"], it["message_id"]))
    objects = grouped(messages, lambda it: it["object"])
    topics = Counter(it["topic"] for it in messages)
    newest = sorted(messages, key=lambda it: it["at"], reverse=True)
    deployed = []
    for (service, change), all in grouped(
        messages, lambda it: (it["object"], it["change"])
    ).items():
        merges = [it["at"] for it in all if it["topic"].endswith(".git.merged")]
        deploys = [it["at"] for it in all if it["topic"].endswith(".deploy.done")]
        if merges and deploys:
            minutes = (deploys[0] - merges[0]).total_seconds() / 60
            deployed.append((deploys[0], change, service, minutes))
    deployed.sort(key=lambda it: (-it[0].timestamp(), it[1]))

    def page(service):
        return {
            "State of each object": [
                {"object": name, **only(all[-1], "topic", "change", "at"), "messages": len(all)}
                for name, all in sorted(objects.items())
            ],
            "Lead time from merge to deploy": [
                {
                    "object": name,
                    "deploys": len(all),
                    "mean_minutes": Near(sum(it[3] for it in all) / len(all)),
                    "longest_minutes": Near(max(it[3] for it in all)),
                }
                for name, all in sorted(grouped(deployed, lambda it: it[2]).items())
            ],
            "Latest deploys": [
                {"change": change, "deployed_at": at, "minutes": Near(minutes)}
                for at, change, name, minutes in deployed
                if name == service
            ][:5],
            "Timeline": [only(it, "topic", "change", "author") for it in newest[:200]],
            "Topics": [{"topic": it, "messages": count} for it, count in sorted(topics.items())],
        }

    return page


def cost(rounds):
    prices = current(rounds, ["sku", "valid_from"], "set_prices")
    teams = {it["resource_id"]: it["tags"]["team"] for it in rows_of(rounds, "tag")}
    by_team, by_day, by_sku, billed = Counter(), Counter(), Counter(), Counter()
    for sample in rows_of(rounds, "meter"):
        team, day = teams.get(sample["resource_id"], "untagged"), sample["at"].date()
        for price in prices:
            if price["sku"] == sample["sku"] and price["valid_from"] <= day < price["valid_to"]:
                amount = sample["quantity"] * price["unit_price"]
                by_team[team] += amount
                by_day[team, day] += amount
                by_sku[team, sample["sku"]] += amount
    for charge in rows_of(rounds, "deliver_aws_bill") + rows_of(rounds, "deliver_azure_bill"):
        team = teams.get(charge["ResourceId"], "untagged")
        billed[team, charge["ChargePeriodStart"].date()] += charge["BilledCost"]

    def compared(key):
        estimate, bill = by_day.get(key), billed.get(key)
        gap = None if None in (estimate, bill) else bill - estimate
        return {"day": key[1], "estimate": estimate, "billed": bill, "gap": gap}

    def forecast(team):
        days = {day.toordinal(): float(it) for (who, day), it in by_day.items() if who == team}
        line = LinearRegression().fit([[day] for day in days], list(days.values()))
        day = max(days) + 7
        amount = Near(line.predict([[day]])[0])
        return {"team": team, "day": date.fromordinal(day), "forecast": amount}

    def page(team, sku, percent):
        days = sorted({key for key in [*by_day, *billed] if key[0] == team}, reverse=True)
        return {
            "Cost by team": placed(
                [{"team": it, "estimate": sum} for it, sum in by_team.most_common()]
            ),
            "Estimate against bill": list(map(compared, days[:6])),
            "What if": [
                {
                    "team": it,
                    "estimate": sum,
                    "what_if": sum + by_sku[it, sku] * Decimal(percent) / 100,
                }
                for it, sum in sorted(by_team.items())
            ],
            "Daily cost in a week": list(map(forecast, sorted(by_team))),
        }

    return page
