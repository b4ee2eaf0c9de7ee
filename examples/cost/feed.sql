-- Each resource reports its usage every second.
INSERT INTO cost.usage
SELECT 'aws-' || n, CASE WHEN n % 4 = 2 THEN 'gpu-hour' ELSE 'vm-hour' END,
       :seconds * random() * CASE WHEN n % 4 = 2 THEN 0.01 ELSE 0.03 END, now()
FROM generate_series(0, 23) AS resources (n);
