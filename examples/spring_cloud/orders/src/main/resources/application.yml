server.port: 8081
spring:
  application.name: orders
  cloud.openfeign.client.config.stock.retryer: feign.Retryer$Default
eureka.client.service-url.defaultZone: http://localhost:8761/eureka/
