-- Forty records, with a dozen reviews each.
INSERT INTO shop.products
SELECT n, (ARRAY['Blue', 'Quiet', 'Electric', 'Northern', 'Paper', 'Late', 'Golden', 'Wild'])[1 + n / 5]
          || (ARRAY[' Rivers', ' Hours', ' Gardens', ' Signals', ' Roads'])[1 + (n + n / 5) % 5],
       n % 5, 11.99 + n % 9
FROM generate_series(0, 39) AS products (n);

INSERT INTO retail.reviews
SELECT n, n % 40, customer,
       (ARRAY['Ada', 'Bruno', 'Chen', 'Dara', 'Emil', 'Farah', 'Gus', 'Hana'])[1 + customer % 8]
         || ' ' || chr((65 + customer % 23)::int) || '.',
       stars,
       (ARRAY['Not for me.', 'One good track.', 'Pleasant enough.', 'Grows on you.', 'A classic.'])[stars]
         || (ARRAY[' It sounds best on headphones.', ' I bought it after hearing them live.',
                   ' Quite unlike their first record.'])[1 + n % 3]
FROM (
  SELECT n, n % 199 AS customer, 5 - floor(random() * random() * 5)::int AS stars
  FROM generate_series(0, 479) AS reviews (n)
) drawn;
