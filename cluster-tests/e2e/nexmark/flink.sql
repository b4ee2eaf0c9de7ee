-- Flink's texts for those of queries.sql that it cannot run as they are. Windows use its table
-- functions over tables with watermarks. It cannot run q6, a frame over rows that change.

-- q5
WITH counts AS (
  SELECT auction, window_start AS begins, count(*) AS n
  FROM HOP(TABLE timed_bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND)
  GROUP BY auction, window_start, window_end
)
SELECT auction, n, begins FROM counts
JOIN (SELECT begins AS s, max(n) AS most FROM counts GROUP BY begins) tops
  ON begins = s AND n >= most;

-- q7
SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
FROM bid b JOIN (
  SELECT max(price) AS price, window_start AS begins
  FROM TUMBLE(TABLE timed_bid, DESCRIPTOR(date_time), INTERVAL '10' SECOND)
  GROUP BY window_start, window_end
) tops ON b.price = tops.price
WHERE b.date_time BETWEEN tops.begins AND tops.begins + INTERVAL '10' SECOND;

-- q8
SELECT p.id, p.name, p.window_start AS begins
FROM (
  SELECT id, name, window_start, window_end
  FROM TUMBLE(TABLE timed_person, DESCRIPTOR(date_time), INTERVAL '10' SECOND)
  GROUP BY id, name, window_start, window_end
) p JOIN (
  SELECT seller, window_start, window_end
  FROM TUMBLE(TABLE timed_auction, DESCRIPTOR(date_time), INTERVAL '10' SECOND)
  GROUP BY seller, window_start, window_end
) a ON p.id = a.seller AND p.window_start = a.window_start AND p.window_end = a.window_end;

-- q10
SELECT auction, bidder, price, DATE_FORMAT(date_time, 'yyyy-MM-dd') AS day,
       DATE_FORMAT(date_time, 'HH:mm') AS minute
FROM bid;

-- q11
SELECT bidder, count(*) AS bids, SESSION_START(date_time, INTERVAL '10' SECOND) AS begins
FROM timed_bid GROUP BY bidder, SESSION(date_time, INTERVAL '10' SECOND);

-- q12
SELECT bidder, count(*) AS bids, window_start AS begins
FROM TUMBLE(TABLE timed_bid, DESCRIPTOR(date_time), INTERVAL '10' SECOND)
GROUP BY bidder, window_start, window_end;
