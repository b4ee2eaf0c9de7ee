UPDATE finance.prices SET unit_price = $3 WHERE sku = $1 AND valid_from = $2;
