"""The back end of a cycling app: segment leaderboards, and routes that follow what riders do."""

from alluvium_client import Client, Row

PREFERENCES = ["popularity", "distance", "elevation", "interruptions"]

LEADERBOARD = """
    SELECT place, athlete_id, best_s FROM fitness.leaders WHERE segment_id = $1
    ORDER BY place, athlete_id LIMIT 5"""
LEADERBOARD_OF_YEAR = """
    SELECT rank() OVER (ORDER BY best_s) AS place, athlete_id, best_s FROM (
      SELECT athlete_id, best_s FROM fitness.best_of_year WHERE segment_id = $1 AND year = $2
      ORDER BY best_s LIMIT 5
    ) first ORDER BY place, athlete_id"""
MY_PLACES = """
    SELECT segment_id, place, best_s, efforts FROM (
      SELECT *, rank() OVER (PARTITION BY segment_id ORDER BY best_s) AS place FROM fitness.best
    ) ranked WHERE athlete_id = $1 ORDER BY segment_id"""
MY_PLACES_BY_YEAR = """
    SELECT year, place, best_s FROM (
      SELECT *, rank() OVER (PARTITION BY segment_id, year ORDER BY best_s) AS place
      FROM fitness.best_of_year
    ) ranked WHERE athlete_id = $1 AND segment_id = $2 ORDER BY year"""
ROUTE = """
    SELECT node, total_cost, x, y, length_m, climb_m
    FROM shortest_path((SELECT source, target, {cost} AS cost FROM fitness.road_costs), $1, $2) path
    JOIN fitness.road_costs ON source = previous AND target = node
    ORDER BY step"""
MINUTES = "SELECT predict(model, $2, $3) / 60 AS minutes FROM fitness.pace WHERE athlete_id = $1"


class Rides:
    """Each method that writes returns once its rows are durable, and stores them only once."""

    def __init__(self, db: Client) -> None:
        self.db = db
        self.efforts = db.producer("rides-efforts", "fitness.efforts")
        self.passes = db.producer("rides-passes", "fitness.passes")

    def load_roads(self, roads: list[Row]) -> None:
        with self.db.producer("rides-roads", "fitness.roads") as producer:
            producer.extend(roads[producer.position :])

    def load_segments(self, segments: list[Row]) -> None:
        with self.db.producer("rides-segments", "fitness.segments") as producer:
            producer.extend(segments[producer.position :])

    def load_athletes(self, athletes: list[Row]) -> None:
        with self.db.producer("rides-athletes", "fitness.athletes") as producer:
            producer.extend(athletes[producer.position :])

    def upload(self, efforts: list[Row]) -> None:
        with self.efforts:
            self.efforts.extend(efforts)

    def delete_efforts(self, keys: list[Row]) -> None:
        self.upload([{**key, "_deleted": True} for key in keys])

    def record_passes(self, passes: list[Row]) -> None:
        with self.passes:
            self.passes.extend(passes)

    def route(self, preference: str, start: int, end: int) -> list[Row]:
        """Returns the roads of the best route, in order."""
        if preference not in PREFERENCES:
            raise ValueError(f"choose one of {', '.join(PREFERENCES)}")
        return self.db.query(ROUTE.format(cost=preference), start, end).rows()

    def page(
        self,
        athlete: str = "7",
        segment: str = "1",
        year: str = "2024",
        start: str = "0",
        end: str = "399",
    ) -> dict[str, list[Row]]:
        me, query = int(athlete), self.db.query
        summaries, points = [], []
        for preference in PREFERENCES:
            roads = self.route(preference, int(start), int(end))
            length, climb = (sum(road[it] for road in roads) for it in ["length_m", "climb_m"])
            summary = {"route": preference, "length_m": length, "climb_m": climb, "minutes": None}
            summaries.append(summary | next(iter(query(MINUTES, me, length, climb).rows()), {}))
            points += [{"line": preference, "x": road["x"], "y": road["y"]} for road in roads]
        return {
            "All time": query(LEADERBOARD, int(segment)).rows(),
            "In that year": query(LEADERBOARD_OF_YEAR, int(segment), int(year)).rows(),
            "My places": query(MY_PLACES, me).rows(),
            "My place by year": query(MY_PLACES_BY_YEAR, me, int(segment)).rows(),
            "Routes, with my predicted time": summaries,
            "Map": points,
        }
