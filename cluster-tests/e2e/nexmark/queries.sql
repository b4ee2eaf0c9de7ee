-- The 23 queries of the Nexmark benchmark as github.com/nexmark/nexmark numbers them, in our own
-- words. Where DuckDB needs another text, that follows a line "-- DuckDB". Sort orders are total,
-- so that both systems break ties alike.

-- q0: pass through
SELECT auction, bidder, price, date_time, extra FROM bid;

-- q1: currency conversion
SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM bid;

-- q2: selection
SELECT auction, price FROM bid WHERE auction % 123 = 0;

-- q3: local item suggestion
SELECT p.name, p.city, p.state, a.id
FROM auction a JOIN person p ON a.seller = p.id
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');

-- q4: average price for a category
SELECT category, avg(final) AS average
FROM (
  SELECT a.id, a.category, max(b.price) AS final
  FROM auction a JOIN bid b ON a.id = b.auction AND b.date_time BETWEEN a.date_time AND a.expires
  GROUP BY a.id, a.category
) finals
GROUP BY category;

-- q5: hot items
WITH counts AS (
  SELECT auction, hop(date_time, INTERVAL '2 seconds', INTERVAL '10 seconds') AS start, count(*) AS n
  FROM bid GROUP BY 1, 2
)
SELECT auction, n, start FROM counts
JOIN (SELECT start AS s, max(n) AS most FROM counts GROUP BY start) tops ON start = s AND n >= most
-- DuckDB
WITH counts AS (
  SELECT auction, time_bucket(INTERVAL 2 SECOND, date_time) - to_seconds(2 * back) AS start,
         count(*) AS n
  FROM bid, range(5) r (back) GROUP BY 1, 2
)
SELECT auction, n, start FROM counts QUALIFY n = max(n) OVER (PARTITION BY start);

-- q6: average selling price by seller
SELECT seller, id, avg(price) OVER (
  PARTITION BY seller ORDER BY date_time, id ROWS BETWEEN 10 PRECEDING AND CURRENT ROW
) AS average
FROM (
  SELECT a.id, a.seller, b.price, b.date_time,
         row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.date_time) AS place
  FROM auction a JOIN bid b ON a.id = b.auction AND b.date_time BETWEEN a.date_time AND a.expires
) ranked
WHERE place = 1;

-- q7: highest bid
SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
FROM bid b JOIN (
  SELECT max(price) AS price, tumble(date_time, INTERVAL '10 seconds') AS start FROM bid GROUP BY 2
) tops ON b.price = tops.price
WHERE b.date_time BETWEEN tops.start AND tops.start + INTERVAL '10 seconds';

-- q8: monitor new users
SELECT p.id, p.name, p.start
FROM (SELECT DISTINCT id, name, tumble(date_time, INTERVAL '10 seconds') AS start FROM person) p
JOIN (SELECT DISTINCT seller, tumble(date_time, INTERVAL '10 seconds') AS start FROM auction) a
  ON p.id = a.seller AND p.start = a.start;

-- q9: winning bids
SELECT id, item_name, seller, category, bidder, price, bid_time
FROM (
  SELECT a.id, a.item_name, a.seller, a.category, b.bidder, b.price, b.date_time AS bid_time,
         row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.date_time) AS place
  FROM auction a JOIN bid b ON a.id = b.auction AND b.date_time BETWEEN a.date_time AND a.expires
) ranked
WHERE place <= 1;

-- q10: log by day and minute
SELECT auction, bidder, price, to_char(date_time, 'YYYY-MM-DD') AS day,
       to_char(date_time, 'HH24:MI') AS minute
FROM bid
-- DuckDB
SELECT auction, bidder, price, strftime(date_time, '%Y-%m-%d'), strftime(date_time, '%H:%M') FROM bid;

-- q11: user sessions
SELECT bidder, count(*) AS bids, session(date_time, INTERVAL '10 seconds') AS start,
       max(date_time) AS last
FROM bid GROUP BY 1, 3
-- DuckDB
SELECT bidder, count(*), min(date_time), max(date_time)
FROM (
  SELECT *, sum(begins) OVER (PARTITION BY bidder ORDER BY date_time) AS number
  FROM (
    SELECT bidder, date_time, coalesce(
      date_time - lag(date_time) OVER (PARTITION BY bidder ORDER BY date_time) >= INTERVAL 10 SECOND,
      true
    )::int AS begins
    FROM bid
  )
)
GROUP BY bidder, number;

-- q12: bids by window. The benchmark uses processing time, which no other system can reproduce.
SELECT bidder, count(*) AS bids, tumble(date_time, INTERVAL '10 seconds') AS start
FROM bid GROUP BY 1, 3;

-- q13: join with a side input
SELECT b.auction, b.bidder, b.price, b.date_time, s.value
FROM bid b JOIN side_input s ON b.auction % 100 = s.key;

-- q14: calculation
SELECT auction, bidder, 0.908 * price AS price,
       CASE WHEN extract(hour FROM date_time) BETWEEN 8 AND 18 THEN 'day'
            WHEN extract(hour FROM date_time) NOT BETWEEN 7 AND 19 THEN 'night'
            ELSE 'other' END AS period,
       length(extra) - length(replace(extra, 'c', '')) AS c_count
FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15: bidding statistics by day
SELECT date_time::date AS day, count(*) AS bids,
       count(*) FILTER (WHERE price < 10000) AS low_bids,
       count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bids,
       count(*) FILTER (WHERE price >= 1000000) AS high_bids,
       count(DISTINCT bidder) AS bidders,
       count(DISTINCT bidder) FILTER (WHERE price < 10000) AS low_bidders,
       count(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bidders,
       count(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS high_bidders,
       count(DISTINCT auction) AS auctions,
       count(DISTINCT auction) FILTER (WHERE price < 10000) AS low_auctions,
       count(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_auctions,
       count(DISTINCT auction) FILTER (WHERE price >= 1000000) AS high_auctions
FROM bid GROUP BY 1;

-- q16: bidding statistics by channel
SELECT channel, date_time::date AS day, max(date_trunc('minute', date_time)) AS minute,
       count(*) AS bids,
       count(*) FILTER (WHERE price < 10000) AS low_bids,
       count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bids,
       count(*) FILTER (WHERE price >= 1000000) AS high_bids,
       count(DISTINCT bidder) AS bidders,
       count(DISTINCT bidder) FILTER (WHERE price < 10000) AS low_bidders,
       count(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bidders,
       count(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS high_bidders,
       count(DISTINCT auction) AS auctions,
       count(DISTINCT auction) FILTER (WHERE price < 10000) AS low_auctions,
       count(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_auctions,
       count(DISTINCT auction) FILTER (WHERE price >= 1000000) AS high_auctions
FROM bid GROUP BY 1, 2;

-- q17: auction statistics
SELECT auction, date_time::date AS day, count(*) AS bids,
       count(*) FILTER (WHERE price < 10000) AS low_bids,
       count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bids,
       count(*) FILTER (WHERE price >= 1000000) AS high_bids,
       min(price) AS lowest, max(price) AS highest, avg(price) AS average, sum(price) AS total
FROM bid GROUP BY 1, 2;

-- q18: last bid
SELECT auction, bidder, price, channel, url, date_time, extra
FROM (
  SELECT *, row_number() OVER (PARTITION BY bidder, auction ORDER BY date_time DESC) AS place FROM bid
) ranked
WHERE place <= 1;

-- q19: top 10 prices of each auction
SELECT * FROM (
  SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC, date_time) AS place FROM bid
) ranked
WHERE place <= 10;

-- q20: bids with their auctions
SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.date_time, a.item_name, a.expires, a.seller
FROM bid b JOIN auction a ON b.auction = a.id WHERE a.category = 10;

-- q21: channel ids
SELECT auction, bidder, price, channel,
       CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2'
            WHEN 'baidu' THEN '3' ELSE split_part(url, 'channel_id=', 2) END AS channel_id
FROM bid
WHERE url LIKE '%channel_id=%' OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22: URL directories
SELECT auction, bidder, price, channel, split_part(url, '/', 4) AS dir1,
       split_part(url, '/', 5) AS dir2, split_part(url, '/', 6) AS dir3
FROM bid;
