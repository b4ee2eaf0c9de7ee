"""The back end of a record shop: it records orders, reviews and votes, and reads product pages."""

import psycopg
from alluvium_client import Client, Row

PANELS = {
    "Product": """
        SELECT title, genre, reviews, score FROM retail.ratings WHERE product_id = $1""",
    "Most helpful reviews": """
        SELECT place, review_id, stars, body, helpful, votes, wilson
        FROM retail.top_reviews WHERE product_id = $1 ORDER BY place""",
    "Customers also bought": """
        SELECT place, title, orders FROM retail.also_bought WHERE product_id = $1 ORDER BY place""",
    "Sold in the last hour": """
        SELECT price, copies, revenue FROM retail.sales WHERE product_id = $1 ORDER BY price""",
}
BEST_RATED = """
    SELECT product_id, title, reviews, score FROM retail.ratings
    ORDER BY score DESC, product_id LIMIT 5"""


class Shop:
    """Each method that writes returns once its rows are durable, and stores them only once."""

    def __init__(self, db: Client, postgres: str) -> None:
        self.db, self.postgres = db, postgres
        self.order_lines = db.producer("shop", "retail.order_lines")
        self.reviews = db.producer("shop-reviews", "retail.reviews")
        self.votes = db.producer("shop-votes", "retail.votes")

    def open(self, products: list[Row]) -> None:
        """Fills the catalog, and waits until orders find their prices."""
        self.edit_catalog(products)
        self.db.script("WAIT FOR SOURCE shop; SELECT count(*) FROM retail.sales")

    def edit_catalog(self, products: list[Row]) -> None:
        """Adds or renames products in PostgreSQL. The source brings that into the views."""
        upsert = """
            INSERT INTO shop.products
            SELECT %(product_id)s, %(title)s, genre_id, %(price)s
            FROM shop.genres WHERE name = %(genre)s
            ON CONFLICT (product_id) DO UPDATE SET title = excluded.title"""
        with psycopg.connect(self.postgres) as connection:
            connection.cursor().executemany(upsert, products)

    def place_orders(self, lines: list[Row]) -> None:
        with self.order_lines:
            self.order_lines.extend(lines)

    def post_reviews(self, reviews: list[Row]) -> None:
        with self.reviews:
            self.reviews.extend(reviews)

    def withdraw_reviews(self, keys: list[Row]) -> None:
        self.post_reviews([{**key, "_deleted": True} for key in keys])

    def vote(self, votes: list[Row]) -> None:
        """A customer's second vote on a review replaces the first."""
        with self.votes:
            self.votes.extend(votes)

    def withdraw_votes(self, keys: list[Row]) -> None:
        self.vote([{**key, "_deleted": True} for key in keys])

    def page(self, product: str = "1") -> dict[str, list[Row]]:
        """Reads a few stored rows for each panel, however many orders and votes there are."""
        page = {title: self.db.query(sql, int(product)).rows() for title, sql in PANELS.items()}
        return page | {"Best rated": self.db.query(BEST_RATED).rows()}
