server.port: 8082
spring:
  application.name: stock
  datasource:
    url: jdbc:postgresql://localhost:5432/stock
    username: stock
    password: example
eureka.client.service-url.defaultZone: http://localhost:8761/eureka/
